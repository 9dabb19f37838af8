"""Text that people write or read: its decoding, quantities, wording and progress."""
