"""The commands ``compare`` and ``report``, and the parts that they share with ``run``."""
