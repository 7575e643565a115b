"""The parts of bench/breadth."""
