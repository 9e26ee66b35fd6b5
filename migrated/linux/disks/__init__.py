"""What file systems can do, and the room that they and their quotas leave."""
