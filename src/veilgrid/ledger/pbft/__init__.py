"""pBFT consensus, independent of the application."""
