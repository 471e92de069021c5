"""The state machine of one party in one computation."""
