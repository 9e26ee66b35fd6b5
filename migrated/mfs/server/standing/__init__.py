"""What only a standing connection needs: one on which jobs keep starting."""
