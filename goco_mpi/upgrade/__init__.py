"""Convert the stored files of earlier releases when they are read. No other code asks for a version."""
