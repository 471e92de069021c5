"""The experiments of [Sun 2024] on decentralisation, security and privacy, as one study."""
