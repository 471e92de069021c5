"""The masked scheme: workers solve masked problems, and validators verify and record them."""
