"""The `sealed` scheme: exchange ADMM whose network step, checks and settlement run under MPC."""
