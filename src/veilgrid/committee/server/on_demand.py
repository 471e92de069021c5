"""Request a result from a standing committee between two intervals, as one of its members."""

import time
from urllib.parse import urlencode

from veilgrid.committee.server.verify_results import check_lines
from veilgrid.deploy.settings import Settings
from veilgrid.errors import Finding, InputError, TransportError
from veilgrid.source import messages as wire
from veilgrid.source.https import CoordinatorConnection


def request_result(settings: Settings, question: str, wait_s: float) -> bytes:
    """Return the next signed result, as a line of the results log.

    Parameters
    ----------
    settings
        The settings of a committee process whose keys are on this host.
    question
        The name of the query; empty if the committee has only one.
    wait_s
        Timeout for the response.

    Raises
    ------
    InputError
        The query does not exist or does not allow requests between intervals.
    TransportError
        The coordinator does not respond or has no valid result.
    """
    deployment = settings.deployment
    coordinator = next(process for process in deployment.process if process.role == "coordinator")
    authority = (settings.keys_folder / f"{settings.node}.ca.pem").read_text(encoding="ascii")
    time_s, scope = int(time.time()), wire.scoped(deployment.name, question)
    about = str(settings.node), time_s
    signature = wire.sign_statement(scope, wire.ASKING, settings.signer(), *about)
    line = CoordinatorConnection(
        coordinator.host, coordinator.source_port or 0, coordinator.node, authority
    )
    try:
        path = f"/ask?{urlencode({'question': question})}"
        asking = wire.Asking(*about, signature)
        answer = line.ask("POST", path, asking, wire.Answer, wait_s)
    finally:
        line.close()
    if answer is not None and answer.reason == "figure":
        figure = answer.figure.encode()
        (checked,) = check_lines([figure], deployment)
        if checked.problem:
            raise TransportError(f"the answer {checked.problem}")
        return figure
    detail = "no answer" if answer is None else answer.detail
    if answer is not None and answer.reason in ("unknown", "refused"):
        raise InputError(
            [Finding("--question" if answer.reason == "unknown" else deployment.name, detail)]
        )
    raise TransportError(detail)
