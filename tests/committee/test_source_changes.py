"""Sources are added to and removed from a committee, and parties check every change."""

import json
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from tests.support.community import veilgrid
from veilgrid.committee.server.node import current_queries
from veilgrid.committee.server.source_changes import SourceAdded, SourceRemoved, load_changes
from veilgrid.committee.server.source_updates import fetch_changes
from veilgrid.deploy.settings import Settings, read_settings
from veilgrid.errors import InputError, TransportError
from veilgrid.source.sender import read_invitation

BOUNDS = ("--lower", -5, "--upper", 12)


def create(home: Path, *options: str) -> Path:
    table = home / "meters.csv"
    table.write_text("source,tier,lower,upper\na,household,0,9\nb,household,0,9\nc,dso,0,9\n")
    queries = ("homes: function=mean tiers=household", "pair: function=sum sources=b,c")
    questions = [word for query in queries for word in ("--question", query)]
    veilgrid("committee", "init", home / "street", "--sources", table, *questions, *options)
    return home / "street"


def settings(folder: Path, node: str) -> Settings:
    return read_settings(folder / "nodes" / f"{node}.toml")


def sources(process: Settings) -> dict[str, str]:
    return {name: "".join(query.rows) for name, query in current_queries(process).items()}


def test_changes_reach_the_queries_and_leave_the_agreed_files_alone(tmp_path: Path) -> None:
    folder = create(tmp_path)
    before = {path: path.read_bytes() for path in folder.glob("*.toml")}
    output = veilgrid("committee", "add", folder, "d", "--tier", "household", *BOUNDS, "--json")
    assert read_invitation(Path(json.loads(output)["invitation"])).source == "d"
    veilgrid("committee", "add", folder, "e", "--tier", "dso", *BOUNDS, "--question", "pair")
    veilgrid("committee", "remove", folder, "b")
    assert sources(settings(folder, "coordinator")) == {"homes": "ad", "pair": "ce"}
    assert {path: path.read_bytes() for path in before} == before


def test_an_invalid_change_changes_nothing(tmp_path: Path) -> None:
    folder = create(tmp_path)
    (folder / "invitations" / "a.invitation").unlink()
    household = ("--tier", "household", *BOUNDS)
    for arguments, problem in (
        (("add", folder, "a", *household), "is or was a source"),
        (("add", folder, "b", *household), "file name of another invitation"),
        (("add", folder, "d", "--tier", "dso", *BOUNDS), "would take part in no query"),
        (("add", folder, "d", *household, "--question", "x"), "is not a named query"),
        (("add", folder, "d", *household, "--lower", 13), "the lower one first"),
        (("add", folder, "d", *household, "--reliability", 2), "key reliability"),
        (("remove", folder, "a"), "at least 2 are needed"),
        (("remove", folder, "x"), "is not a source"),
    ):
        with pytest.raises(InputError, match=problem):
            veilgrid("committee", *arguments)
    assert load_changes(settings(folder, "coordinator")) == ()
    assert sorted(path.stem for path in folder.glob("invitations/*")) == ["b", "c"]


def test_a_party_lets_the_coordinator_neither_rewrite_the_list_nor_change_bounds(
    tmp_path: Path,
) -> None:
    """With narrower bounds, the range check would tell the coordinator about a reading."""
    folder = create(tmp_path)
    veilgrid("committee", "add", folder, "d", "--tier", "household", *BOUNDS)
    party, (added,) = settings(folder, "party-1"), load_changes(settings(folder, "coordinator"))

    def offer(*changes: object) -> bool:
        coordinator = SimpleNamespace(ask=lambda *_: changes)
        return fetch_changes(coordinator, party, load_changes(party))

    assert offer(added)
    assert not offer(added)
    narrowed = SourceAdded(msgspec.structs.replace(added.source, upper=1.0))
    for rewritten in ((), (narrowed,)):
        with pytest.raises(TransportError, match="dropped or altered"):
            offer(*rewritten)
    with pytest.raises(InputError, match="is or was a source"):
        offer(added, SourceRemoved("d"), narrowed)
    assert load_changes(party) == (added,)


def test_fixed_sources_stay_fixed(tmp_path: Path) -> None:
    folder = create(tmp_path, "--fixed-sources")
    with pytest.raises(InputError, match="fixes the sources"):
        veilgrid("committee", "add", folder, "d", "--tier", "household", *BOUNDS)
