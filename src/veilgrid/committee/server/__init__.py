"""Processes, HTTP interface and files of the standing committee."""
