"""Coordination between neighbouring sites: exchange ADMM along the tree, or consensus ADMM."""
