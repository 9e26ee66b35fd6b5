"""What a file server does about the changes at home that an invalidation alone does not cover."""
