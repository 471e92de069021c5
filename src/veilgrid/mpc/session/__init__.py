"""The parties and the coordinator of a committee that runs many computations."""
