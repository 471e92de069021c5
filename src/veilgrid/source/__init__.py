"""The client with which a meter, battery or gateway takes part in a committee's rounds.

It depends only on msgspec, PyNaCl and cryptography, and imports no planning or MPC code, so it is
small and starts quickly.
"""
