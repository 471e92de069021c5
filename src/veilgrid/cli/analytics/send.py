"""``veilgrid send``: one source's readings, handed in to a committee."""

import contextlib
import json
import math
import queue
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

import click

from veilgrid.deploy.devices.meter_inputs import (
    Access,
    Followed,
    MeterValue,
    OnTopic,
    added,
    in_file,
    on_web,
)
from veilgrid.deploy.mqtt import broker_at
from veilgrid.errors import Finding, InputError
from veilgrid.source.messages import RoundOffer
from veilgrid.source.sender import Order, Result, Sender, read_invitation

_KEYS: Final = ".source"
_MARKET: Final = "market"
_WEB: Final = ("http://", "https://")


@click.command()
@click.argument("invitation", type=click.Path(path_type=Path))
@click.option("--value", type=float, help="The reading, in the unit of its bounds.")
@click.option(
    "--follow",
    multiple=True,
    help="Send in every interval: what this file or http(s) address says; of several the sum.",
)
@click.option("--mqtt", metavar="HOST[:PORT]", help="Broker of --topic. Port 1883, TLS 8883.")
@click.option(
    "--topic",
    multiple=True,
    help="Send in every interval: the last message of this MQTT topic; of several the sum.",
)
@click.option("--pick", help="Where the number is in JSON, e.g. power.value.")
@click.option("--user", help="Of the address or the broker.")
@click.option(
    "--password-file", type=click.Path(path_type=Path), help="Its first line is the password."
)
@click.option("--token-file", type=click.Path(path_type=Path), help="The same with a token.")
@click.option("--authority", type=click.Path(path_type=Path), help="Who signs its certificate.")
@click.option("--buy", type=float, help="In a market: so much, at --price or less.")
@click.option("--sell", type=float, help="In a market: so much, at --price or more.")
@click.option("--price", type=float, help="Of an order, a unit.")
@click.option(
    "--rounds", type=click.IntRange(min=1), help="End after so many; an order is sent once."
)
@click.option(
    "--keys", type=click.Path(path_type=Path), help="The source's own keys. Default: beside it."
)
@click.option("--wait", "wait_s", type=float, help="Seconds to wait for a round. Default: a day.")
@click.option("--seed", type=int, help="Accepted by every verb; keys are never repeatable.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object a reading.")
def send(
    invitation: Path,
    value: float | None,
    buy: float | None,
    sell: float | None,
    price: float | None,
    rounds: int | None,
    keys: Path | None,
    wait_s: float | None,
    seed: int | None,  # noqa: ARG001 - part of the contract
    as_json: bool,
    **where: Any,
) -> int:
    """Send a reading to the committee that INVITATION names, and say whether it counted.

    The reading leaves this process in shares; no party and no coordinator can read it. The first
    time the source makes keys of its own, which stay here.

    Examples:
      veilgrid send meter-17.invitation --value 3.2

      veilgrid send meter-17.invitation --follow meter.csv

      veilgrid send meter-17.invitation --follow http://meter/status --pick power.value

      veilgrid send meter-17.invitation --mqtt homeassistant.local --topic meters/17

      veilgrid send meter-17.invitation --buy 5 --price 120
    """
    order = _order(buy, sell, price)
    _check(value, rounds, wait_s, where, has_order=order is not None)
    found = read_invitation(invitation)
    kept = keys or invitation.with_suffix(_KEYS)
    most_s = 86_400.0 if wait_s is None else wait_s
    with (
        contextlib.ExitStack() as held,
        Sender(found, kept, lambda text: click.echo(text, err=True)) as sender,
    ):
        read = _place_of(where, held)
        reading = (lambda _: value) if read is None else Followed(read)
        began = time.monotonic()
        listed = sender.questions(most_s)
        has_reading = value is not None or read is not None
        questions = _asked_of(listed, has_order=order is not None, has_reading=has_reading)
        most_s -= time.monotonic() - began

        def work(one: Sender) -> bool:
            if listed[one.question] == _MARKET:
                return _sent_in_rounds(one, lambda _: order, rounds or 1, most_s, as_json=as_json)
            count = 1 if read is None else rounds
            return _sent_in_rounds(one, reading, count, most_s, as_json=as_json)

        return 0 if all(for_each(sender, questions, work)) else 1


def _place_of(
    where: Mapping[str, Any], held: contextlib.ExitStack
) -> Callable[[], MeterValue] | None:
    """Return what reads where the readings are; None if none are followed."""
    follow, pick, user, authority = (
        where[name] for name in ("follow", "pick", "user", "authority")
    )
    if where["mqtt"] is not None:
        broker = broker_at(where["mqtt"], user, where["password_file"], authority)
        topics = [OnTopic(broker, name, pick) for name in where["topic"]]
        for topic in topics:
            held.callback(topic.close)
        return added(topics)
    if not follow:
        return None
    access = Access(
        **{name: where[name] for name in ("user", "password_file", "token_file", "authority")}
    )
    return added(
        [
            on_web(one, pick, access) if one.startswith(_WEB) else in_file(Path(one), pick)
            for one in follow
        ]
    )


def _order(buy: float | None, sell: float | None, price: float | None) -> Order | None:
    """Return the order that was typed, if any."""
    if buy is None and sell is None and price is None:
        return None
    quantity = buy if sell is None else sell
    if (buy is None) == (sell is None) or quantity is None or price is None:
        raise InputError([Finding("--buy, --sell", "one of the two is needed, and --price")])
    if not (math.isfinite(quantity) and quantity > 0 and math.isfinite(price)):
        problem = f"{quantity:g} at {price:g}"
        raise InputError([Finding("--buy, --sell, --price", problem, "a quantity above 0")])
    return Order(quantity if sell is None else -quantity, price)


def _asked_of(listed: Mapping[str, str], *, has_order: bool, has_reading: bool) -> list[str]:
    """Return the questions for which there is something to send."""
    chosen = [
        name
        for name, function in listed.items()
        if (has_order if function == _MARKET else has_reading)
    ]
    if chosen:
        return chosen
    if has_order:
        raise InputError([Finding("--buy, --sell", "it takes part in no market", "send --value")])
    advice = "send --buy or --sell with --price"
    raise InputError([Finding("--value, --follow", "it takes part in a market alone", advice)])


def _check(
    value: float | None,
    rounds: int | None,
    wait_s: float | None,
    where: Mapping[str, Any],
    *,
    has_order: bool,
) -> None:
    follow, mqtt = where["follow"] or None, where["mqtt"]
    findings = []
    count = sum(one is not None for one in (value, follow, mqtt))
    if count > 1 or not (count or has_order):
        problem = "one of them is needed, or an order" if not count else "only one can be sent"
        findings.append(Finding("--value, --follow, --mqtt", problem))
    if value is not None and not math.isfinite(value):
        findings.append(Finding("--value", f"is {value}", "a number"))
    if (mqtt is None) != (not where["topic"]):
        findings.append(Finding("--mqtt, --topic", "one is nothing without the other"))
    is_remote = mqtt is not None or any(one.startswith(_WEB) for one in where["follow"])
    for option, is_used in (
        ("rounds", follow or mqtt or has_order),
        ("pick", follow or mqtt),
        *((name, is_remote) for name in ("user", "password_file", "authority")),
        ("token_file", is_remote and mqtt is None),
    ):
        given = rounds if option == "rounds" else where[option]
        if given is not None and not is_used:
            name = f"--{option.replace('_', '-')}"
            findings.append(Finding(name, "has no meaning here", "leave it out"))
    if wait_s is not None and not wait_s > 0:
        findings.append(Finding("--wait", f"is {wait_s:g}", "above 0"))
    if findings:
        raise InputError(findings)


def for_each(
    sender: Sender, questions: Sequence[str], work: Callable[[Sender], bool]
) -> list[bool]:
    """Do the same for all questions at a time, and return what came of it."""
    if len(questions) == 1:
        with sender.about(questions[0]) as one:
            return [work(one)]
    ended: queue.SimpleQueue[bool | BaseException] = queue.SimpleQueue()

    def run(question: str) -> None:
        try:
            with sender.about(question) as one:
                ended.put(work(one))
        except BaseException as error:  # noqa: BLE001 - raised where the command waits
            ended.put(error)

    for question in questions:
        threading.Thread(target=run, args=(question,), daemon=True).start()
    found = []
    for _ in questions:
        result = ended.get()
        if isinstance(result, BaseException):
            raise result
        found.append(result)
    return found


def _sent_in_rounds(
    sender: Sender,
    reading: Callable[[RoundOffer], float | Order | None],
    rounds: int | None,
    wait_s: float,
    *,
    as_json: bool,
) -> bool:
    """Send in every round of a question; return whether all readings counted."""
    counted = done = 0
    while rounds is None or done < rounds:
        offer, value, result = _sent(sender, reading, wait_s)
        _tell(replace(result, question=sender.question), as_json=as_json)
        done, counted = done + 1, counted + result.is_counted
        if (
            value is not None
            and sender.is_held
            and isinstance(reading, Followed)
            and done != rounds
        ):
            sender.rest(offer, partial(reading.differs, value))
    return counted == done


def _sent(
    sender: Sender, reading: Callable[[RoundOffer], float | Order | None], wait_s: float
) -> tuple[RoundOffer, float | Order | None, Result]:
    """Send in the next round, and again if it is repeated; return in which, what, and the end."""
    while True:
        offer = sender.offer(wait_s)
        value = reading(offer)
        if value is None:
            sender.last = offer.opening.number
            return offer, None, Result(offer.opening.number, False, "no reading")
        result = sender.send(offer, value)
        if result is not None:
            return offer, value, result


def _tell(result: Result, *, as_json: bool) -> None:
    if as_json:
        click.echo(json.dumps(asdict(result)))
        return
    head = f"{result.question}: " if result.question else ""
    head += f"round {result.round}"
    if not result.is_counted:
        click.echo(f"{head}: not counted: {result.reason}")
        return
    figure = result.figure
    if result.award is not None:
        click.echo(f"{head}: counted; {_trade_words(result.award, figure)}")
        return
    told = "withheld" if figure["value"] is None else f"{figure['value']:.6g}"
    count = f"{figure['accepted']} sources"
    click.echo(f"{head}: counted; {figure['function']} {told} from {count}")


def _trade_words(award: float, figure: Mapping[str, Any]) -> str:
    if figure["price"] is None:
        return "nobody trades"
    traded = "bought" if award > 0 else "sold"
    own = f"{traded} {abs(award):.6g}" if award else "nothing traded"
    return f"{own} at {figure['price']:.6g}"
