"""The rules of the mean of the gradients that are ready."""
