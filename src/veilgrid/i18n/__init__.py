"""Languages: gettext catalogues, notices with a code and arguments, and formats by locale."""
