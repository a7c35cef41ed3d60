"""Data directories written by earlier releases, which every later release must open completely."""
