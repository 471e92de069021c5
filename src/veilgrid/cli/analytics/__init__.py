"""Commands for private analytics and the standing committee."""
