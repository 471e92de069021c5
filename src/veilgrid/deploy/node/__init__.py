"""One process of a deployment, running day after day."""
