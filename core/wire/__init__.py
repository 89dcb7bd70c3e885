"""Wire and storage formats: commands, results, messages and their encoding."""
