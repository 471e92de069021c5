"""How clients submit secret shares and receive private outputs."""
