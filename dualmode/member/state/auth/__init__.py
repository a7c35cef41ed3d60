"""The replicated auth store: users, roles and their permissions."""
