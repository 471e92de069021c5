"""The output of a run: the results folder, its tables and the self-contained HTML report."""
