"""The forms with which members and the operator change something, and the login that they need."""
