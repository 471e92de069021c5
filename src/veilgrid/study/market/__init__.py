"""``veilgrid study market``: a screened market with simulated participants and manipulators."""
