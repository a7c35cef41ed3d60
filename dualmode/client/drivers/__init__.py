"""The I/O drivers of the client core: blocking sockets, asyncio and trio."""
