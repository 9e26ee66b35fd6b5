"""Which programs start on another node, on which node, and when."""
