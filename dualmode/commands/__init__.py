"""The subcommands that are neither a mode nor `ctl`, and the completion of all subcommands in a shell."""
