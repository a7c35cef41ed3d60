"""What every kind of start shares: opening the data, joining, and the reports that members exchange."""
