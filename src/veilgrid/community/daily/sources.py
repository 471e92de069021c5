"""The sources of each day's prices and network limit, as ``inputs.toml`` names them."""

import re
from typing import Annotated, Final, Literal

import msgspec

from veilgrid.community.daily.messages import toml_text
from veilgrid.errors import Finding, InputError

Quantity = Literal["buy", "sell", "limit"]
QUANTITIES: Final[tuple[Quantity, ...]] = ("buy", "sell", "limit")
OPERATOR_SOURCE: Final = "operator"
"""Stands in the charter for a source that only the operator can read."""
URL_SCHEMES: Final = ("http://", "https://")
_PUBLIC_HOSTS: Final = (
    *("api.awattar.at", "api.awattar.de", "api.energy-charts.info"),
    *("api.octopus.energy", "api.energidataservice.dk"),
)
_NORD_POOL_SENSOR: Final = re.compile(r"sensor\.nordpool_\w+?_[a-z]{3}_\d_\d+_0(\d+)")
"""The custom Nord Pool integration ends a sensor's name with its VAT, such as 025 for 0.25."""
_NET_NORD_POOL_SENSOR: Final = re.compile(r"sensor\.nordpool_\w+?_[a-z]{3}_\d_\d+_0$")
TIBBER_ACTION: Final = "/api/services/tibber/get_prices"
_RETAIL_PATHS: Final = ("/api/tariff/", "/api/states/", TIBBER_ACTION)
"""The paths of evcc and Home Assistant whose prices may include fees and VAT without saying so."""


class Source(
    msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True
):
    """The data source of the buying price, the selling price or the limit; see docs/prices.md.

    Attributes
    ----------
    source
        A file or a URL; with ``openadr``, the base URL of an OpenADR 3 server.
    openadr
        Whether the source is an OpenADR 3 server.
    fixed
        Without a ``source``, use the scenario's tariff and do not warn.
    unit
        The unit of the values. It overrides that of a feed, but not one that a table states.
    factor, surcharge_per_kwh
        Each value is multiplied by the factor, and the surcharge is then added to prices.
    includes_vat_percent
        The VAT that the source's prices include. It is removed if bills add VAT.
    second_source
        The URL of a known public service with the same market price, which fills the gaps.
    eur_rate
        The agreed value of one euro in the community's currency, for a feed that quotes euros.
    token_file, authority
        The files with an access token and with the server's CA certificate.
    client_id, client_secret_file, token_url
        The OAuth 2 client credentials for OpenADR.
    program, targets, target_type
        The OpenADR program, the targets that address this community, and their type in 3.0.
    nordpool_entry, area
        The configuration entry of Home Assistant's Nord Pool integration, and the price area.
        ``source`` is then the base URL of Home Assistant. Energi Data Service takes an area too,
        and Tibber the name of a home.
    auction
        The sequence number of ENTSO-E's day-ahead auction.
    public
        Whether every party can read the source, and every member may see its URL. By default this
        holds only for well-known services that need no login, since a URL may contain a secret.
    min_kw
        For the limit: the lowest one that the source may set.
    """

    source: str = ""
    fixed: bool = False
    openadr: bool = False
    unit: str = ""
    factor: float = 1.0
    surcharge_per_kwh: float = 0.0
    token_file: str = ""
    authority: str = ""
    client_id: str = ""
    client_secret_file: str = ""
    token_url: str = ""
    program: str = ""
    targets: tuple[str, ...] = ()
    target_type: str = ""
    nordpool_entry: str = ""
    area: str = ""
    auction: int = 1
    public: bool | None = None
    min_kw: float = 0.0
    includes_vat_percent: Annotated[float, msgspec.Meta(ge=0.0, le=100.0)] | None = None
    second_source: str = ""
    eur_rate: Annotated[float, msgspec.Meta(gt=0.0)] | None = None

    @property
    def may_be_retail(self) -> bool:
        """True for a source whose prices may include fees and VAT."""
        return any(path in self.source for path in _RETAIL_PATHS)

    @property
    def second(self) -> "Source":
        """The second source by itself, with the same conversion."""
        return Source(
            source=self.second_source,
            factor=self.factor,
            surcharge_per_kwh=self.surcharge_per_kwh,
            area=self.area,
            eur_rate=self.eur_rate,
        )

    @property
    def second_source_problem(self) -> str:
        """The reason why the second source cannot stand in for the first, if there is one."""
        if not self.second.is_well_known:
            return "it is not a known public service"
        if self.may_be_retail or self.includes_vat_percent:
            return "it is not used, since the first need not be a bare market price"
        return ""

    @property
    def is_public(self) -> bool:
        """True if the parties read the source themselves; otherwise only the operator does."""
        needs_files = self.token_file or self.authority or self.client_secret_file
        if needs_files or not self.source.startswith(URL_SCHEMES):
            return False
        return self.is_well_known if self.public is None else self.public

    @property
    def is_well_known(self) -> bool:
        """True for the URL of a known price service that needs no login."""
        return self.source.startswith(URL_SCHEMES) and self.source.split("/")[2] in _PUBLIC_HOSTS


class InputsFile(msgspec.Struct, frozen=True, kw_only=True):
    """``inputs.toml``; missing prices are requested again for ``retry_minutes``."""

    retry_minutes: float = 30.0
    buy: Source = Source()
    sell: Source = Source(fixed=True)
    limit: Source = Source()
    requests: Source | None = None


def charter_inputs(config: InputsFile) -> bytes:
    """Return ``inputs.toml`` for the charter, without the operator's addresses or logins."""
    private = {
        name: Source(source=OPERATOR_SOURCE, public=False, min_kw=source.min_kw)
        for name in QUANTITIES
        if (source := getattr(config, name)).source and not source.is_public
    }
    return toml_text(msgspec.structs.replace(config, requests=None, **private)).encode()


def vat_warnings(config: InputsFile, vat_percent: float) -> list[str]:
    """Return a warning if the factor of the purchase price equals the VAT that bills add."""
    if vat_percent <= 0.0 or abs(config.buy.factor - 1.0 - vat_percent / 100.0) > 1e-6:
        return []
    return [
        f"the factor {config.buy.factor:g} of the buy prices looks like VAT, which bills add again "
        f"(vat_percent = {vat_percent:g}); the operator's inputs.toml must give prices net of VAT"
    ]


def check_vat(config: InputsFile, vat_percent: float) -> None:
    """Reject new settings under which bills could add VAT to prices that include it.

    Raises
    ------
    InputError
        A source of retail prices does not state its VAT, or a factor looks like VAT.
    """
    errors = []
    for name in ("buy", "sell") if vat_percent > 0.0 else ():
        source: Source = getattr(config, name)
        where, url = f"inputs.toml, [{name}]", source.source
        is_named = _NORD_POOL_SENSOR.search(url) and source.factor == 1.0
        is_known = is_named or _NET_NORD_POOL_SENSOR.search(url)
        if source.includes_vat_percent is not None:
            continue
        if abs(source.factor - 1.0 - vat_percent / 100.0) <= 1e-6:
            problem = f"has the factor {source.factor:g}, which looks like the VAT that bills add"
            advice = "remove it, or confirm with includes_vat_percent = 0 that it is a markup"
            errors.append(Finding(where, problem, advice))
        elif source.may_be_retail and not is_known:
            problem = "may give prices with VAT, which bills would add again"
            advice = f"state includes_vat_percent = {vat_percent:g}, or 0 if they are net"
            errors.append(Finding(where, problem, advice))
    if errors:
        raise InputError(errors)


def net_of_vat(config: InputsFile, vat_percent: float) -> tuple[InputsFile, list[str]]:
    """Remove the VAT that a source is known to include, if bills add VAT, and report that.

    Unless it states its VAT, a source with a ``factor`` is left as it is, because the factor may
    remove the VAT already. All hosts derive the warnings about a public source from the charter
    and must agree on them, so only a private source gets the warning that its VAT is unknown.
    """
    warnings = []
    for name in ("buy", "sell"):
        source: Source = getattr(config, name)
        sensor = _NORD_POOL_SENSOR.search(source.source)
        may_be_gross = vat_percent > 0.0 and source.factor == 1.0
        if source.includes_vat_percent is not None:
            divisor = 1.0 + source.includes_vat_percent / 100.0 if vat_percent > 0.0 else 1.0
            net = msgspec.structs.replace(source, factor=source.factor / divisor)
            config = msgspec.structs.replace(config, **{name: net})
        elif sensor and may_be_gross:
            rate = float(f"0.{sensor[1]}")
            net = msgspec.structs.replace(source, factor=1.0 / (1.0 + rate))
            config = msgspec.structs.replace(config, **{name: net})
            warnings.append(
                f"the Nord Pool sensor of the {name} prices includes {100 * rate:g} % VAT, which "
                f"is removed; confirm this with factor = {net.factor:.6f} in inputs.toml"
            )
        elif _NET_NORD_POOL_SENSOR.search(source.source):
            continue
        elif vat_percent > 0.0 and source.factor >= 1.0 and source.may_be_retail:
            if source.is_public:
                continue
            warnings.append(
                f"the {name} prices may include VAT, which bills would add again; state "
                f"includes_vat_percent = {vat_percent:g}, or 0 if they are net, in inputs.toml"
            )
    return config, warnings
