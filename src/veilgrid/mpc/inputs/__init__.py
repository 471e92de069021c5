"""Secret-shared inputs from clients, and private outputs to them."""
