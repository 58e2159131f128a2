"""The process of one rank: it runs the script unchanged, and notes what that does. Begin with `main`."""
