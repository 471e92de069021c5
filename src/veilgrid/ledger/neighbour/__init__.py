"""The ledger of a day that neighbours plan without a coordinator [verification 5]."""
