"""State machines of the standing committee, a long-running MPC service."""
