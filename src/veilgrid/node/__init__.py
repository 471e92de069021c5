"""One process of a deployment, which takes part in planning one day after another."""
