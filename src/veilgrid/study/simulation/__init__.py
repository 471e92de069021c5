"""Days on a simulated network, behind `veilgrid simulate`."""
