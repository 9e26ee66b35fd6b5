"""Code shared by the other packages: paths, errors, the control client, cluster key, certificates and frames."""
