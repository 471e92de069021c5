"""The import paths below ``veilgrid.deploy``, which earlier releases offered.

Each of them is another name for a module of ``community``, ``feeds``, ``home``, ``admin``,
``node`` or ``lab``. Nothing in veilgrid imports this package.
"""

import sys

from veilgrid.deploy.moved import MovedModules

sys.meta_path.insert(0, MovedModules())
