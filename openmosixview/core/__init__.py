"""The parts of the web interface that do no I/O: cluster statistics and the text of the metrics."""
