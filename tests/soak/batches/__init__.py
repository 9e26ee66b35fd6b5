"""Batches of jobs under cuts, crashes and kills, judged by the files that they leave."""
