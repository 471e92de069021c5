"""The sharing keys as their definitions state them, interval by interval, for comparison."""

import numpy as np


def allocate_by_definition(net, key, shares=None):
    """Return received and supplied energy; shares have shape (members,) or that of ``net``."""
    shares = np.ones(len(net)) if shares is None else np.asarray(shares, dtype=float)
    shares = np.broadcast_to(shares.reshape(len(net), -1), net.shape)
    received, supplied = np.zeros(net.shape), np.zeros(net.shape)
    for interval in range(net.shape[1]):
        c, g = net[:, interval].clip(min=0), (-net[:, interval]).clip(min=0)
        k = shares[:, interval] / (shares[:, interval].sum() or 1)
        if not c.any() or not g.any():
            continue
        e = np.minimum(c, k * g.sum())
        if key == "pro-rata":
            e = c * min(1, g.sum() / c.sum())
        elif key == "hybrid" and (c - e).sum() > 0:
            e = e + (c - e) * min(1, (g.sum() - e.sum()) / (c - e).sum())
        elif key == "repeated" and k.any():
            # The shared energy is piecewise linear in the level, with a knot for each member.
            knots = np.unique(np.append(c[k > 0] / k[k > 0], 0))
            shared = np.minimum(c, knots[:, None] * k).sum(axis=1)
            e = np.minimum(c, np.interp(g.sum(), shared, knots) * k)
        received[:, interval], supplied[:, interval] = e, g * e.sum() / g.sum()
    return received, supplied


def random_community(seed, members=6, intervals=24):
    """Return net demand in kWh, in whole Wh with ties and zeros, and shares with zeros."""
    random = np.random.default_rng(seed)
    net = random.normal(random.normal(0, 0.6, intervals), 1, (members, intervals)).round(3)
    net[random.random(net.shape) < 0.15] = 0
    net[:, 0], net[:, 1], net[:, 2] = 0, np.abs(net[:, 1]), -np.abs(net[:, 2])
    net[:, 3] = np.resize([1.0, -1.0], members)
    shares = random.integers(0, 5, members).astype(float)
    shares[0] += 1
    return net, shares
