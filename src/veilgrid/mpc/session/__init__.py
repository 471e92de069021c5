"""A committee of MPC parties that runs many computations, and its coordinator."""
