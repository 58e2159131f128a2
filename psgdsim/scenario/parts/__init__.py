"""The parts that a scenario can name: built in, from plugins, or defined in a notebook."""
