"""Make-whole payments, in integers, so that every participant computes the same ones."""

from collections.abc import Sequence


def make_whole(gains: Sequence[int], rent: int) -> list[int]:
    """Return each site's additional payment such that none loses if the community gains.

    Losses are covered by the rent first, then by the sites that gain, in proportion to their gains.
    If both are not enough, nobody gains, and losses are covered in proportion. The result does not
    depend on the order of sites, and the rounding remainder, under a micro-unit per site, goes to
    the rent. Only sums, comparisons and proportions are used, so that it can be computed on secret
    shares.

    Parameters
    ----------
    gains : micro-units
        Cost alone minus cost at marginal prices, of each site.
    rent : micro-units
        The congestion rent; if it is negative, the sites that gain cover it too.
    """
    surpluses, losses = [max(gain, 0) for gain in gains], [max(-gain, 0) for gain in gains]
    total_surplus, total_loss = sum(surpluses), sum(losses)
    required = min(max(total_loss - rent, 0), total_surplus)
    contributions = [
        -(-required * amount // total_surplus) if amount else 0 for amount in surpluses
    ]
    covered = min(rent + sum(contributions), total_loss)
    return [
        contribution - (covered * amount // total_loss if amount else 0)
        for contribution, amount in zip(contributions, losses, strict=True)
    ]
