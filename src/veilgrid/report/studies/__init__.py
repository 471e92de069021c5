"""The content of each study's report, derived from its JSON object."""
