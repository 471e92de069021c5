"""Commands for bills and statements."""
