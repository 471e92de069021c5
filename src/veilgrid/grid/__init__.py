"""Network and device models, and the power flow."""
