"""Commands that set up and run a deployment, in which each participant is a separate process."""
