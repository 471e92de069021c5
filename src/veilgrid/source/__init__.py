"""The client with which a meter, battery or gateway takes part in a committee's rounds.

Such a data *source* secret-shares its readings among the *committee*, the parties of a long-running
MPC service, which computes one aggregate per *round*. The package depends only on msgspec, PyNaCl
and cryptography, and imports no planning or MPC code, so it is small and starts quickly.
"""
