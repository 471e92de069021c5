"""The content of a member's page; `view` puts it together."""
