"""The commands' part in checkpoints: the options of `mosrun`, the saver and the restart."""
