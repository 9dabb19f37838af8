"""From the command line to the function of a command: the Typer application, help and completion."""
