"""Tests of the Raft core: transcripts, comparisons with naive implementations, and small simulated groups."""
