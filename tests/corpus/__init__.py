"""The corpus: real software, built on a virtual cluster and compared with an unmoved build."""
