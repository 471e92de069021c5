"""Bring the log of a restored host up to date from another host's copy [log 5].

A restored party normally catches up with the others. If one host runs most parties, its backup
turns them all back, and they would certify a second history, which the members reject. Every member
holds the certified log, so its copy takes the place of the other parties.
"""

from veilgrid.admin.members.host import Host
from veilgrid.community.log import folder as log_folder
from veilgrid.community.log.follower import is_extension
from veilgrid.errors import Finding, InputError


def export_log(host: Host) -> bytes:
    """Return a host's latest copy of the log, or raise an `InputError` if it has none."""
    if (informed := host.best_informed()) is None:
        advice = "ask a member whose processes have been running"
        raise InputError([Finding(str(host.folder), "has no copy of the log yet", advice)])
    return log_folder.export(informed[0])


def import_log(host: Host, data: bytes, where: str) -> bool:
    """Give a copy to each stopped process that is behind it; return whether there was one.

    Raises
    ------
    SetupError
        The copy is malformed, or belongs to another community.
    InputError
        The copy contradicts what a process holds. Nothing is changed then.
    """
    new = log_folder.verify_export(data, log_folder.log_id(host.main))
    behind = []
    for process in host.processes:
        own = log_folder.read_state(process)
        if own is not None and not (is_extension(own, new) or is_extension(new, own)):
            advice = "restore the backup again, and import the copy before the first start"
            raise InputError([Finding(where, f"contradicts the log of {process.node}", advice)])
        if own is None or own.position < new.position:
            behind.append(process)
    for process in behind:
        wal = log_folder.open_wal(process)
        wal.is_accepted = False
        wal.rewrite([])
        log_folder.install(process, data)
    return bool(behind)
