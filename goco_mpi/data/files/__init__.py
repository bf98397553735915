"""Files that are divided into blocks, which ranks and threads read independently."""
