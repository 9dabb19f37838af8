"""What a call needs on its way: its encoding, its time, its retries and its waits."""
