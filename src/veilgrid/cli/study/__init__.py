"""``veilgrid study``: experiments that each write one illustrated report."""
