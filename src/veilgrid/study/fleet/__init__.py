"""``veilgrid study fleet``: a virtual power plant of simulated batteries."""
