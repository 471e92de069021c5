"""Build the manual as a searchable site, and fail on any broken link or anchor.

The pages link to each other as they do in the repository. They are therefore staged in the same
layout, together with the files to which they link.
"""

import logging
import re
import shutil
import sys
import tempfile
from pathlib import Path

from mkdocs.commands.build import build
from mkdocs.config import load_config

from veilgrid.cli.manual import complete_page

ROOT = Path(__file__).parents[1]
LINK = re.compile(r'\]\(([^)\s#:]+)[)#]|src="([^":]+)"')


def stage(source: Path, staged: Path) -> None:
    """Copy a file into the staged tree, and everything to which it links."""
    target = staged / source.relative_to(ROOT)
    if target.exists() or not source.is_file():
        return
    target.parent.mkdir(parents=True, exist_ok=True)
    if source.suffix != ".md":
        shutil.copyfile(source, target)
        return
    text = complete_page(source.read_text("utf-8"))
    target.write_text(text, "utf-8")
    for link, image in LINK.findall(text):
        stage((source.parent / (link or image)).resolve(), staged)


def main(site: Path) -> None:
    """Write the site into a folder."""
    logging.basicConfig(level=logging.WARNING, format="%(message)s")
    with tempfile.TemporaryDirectory() as staged:
        for page in (ROOT / "README.md", *(ROOT / "docs").rglob("*.md")):
            stage(page, Path(staged))
        config = load_config(str(ROOT / "mkdocs.yml"), docs_dir=staged, site_dir=str(site))
        config.plugins.on_startup(command="build", dirty=False)
        build(config)
    print(f"the manual is in {site / 'index.html'}")


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
