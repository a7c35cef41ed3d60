"""The format of Raft transcripts: commands, each with the exact output that it must produce."""
