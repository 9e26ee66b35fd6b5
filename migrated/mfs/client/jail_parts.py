"""What the FUSE proxy of a jail has, and the client of /mfs has not. Plain data."""

from dataclasses import dataclass

from migrated.mfs.client.cached_reads import CachedReads
from migrated.mfs.client.held_requests import HeldRequests
from migrated.mfs.client.host_copies import HostCopies
from migrated.mfs.client.job_numbers import JobNumbers
from migrated.mfs.client.job_roots import JobRoots


@dataclass(frozen=True, slots=True)
class JailParts:
    """The proxy does without the work of a part that is None."""

    copies: HostCopies | None = None
    """Reads system files from the host's disk if they are equal to home's."""
    cached: CachedReads | None = None
    """With `copies`: shares the large files that the proxy fetches with the host's other proxies."""
    jobs: JobNumbers | None = None
    """Tells the server of a standing connection which job has made a request."""
    roots: JobRoots | None = None
    """Marks the changes that the root of a job asks for."""
    held: HeldRequests | None = None
    """Takes the requests that need a recall (as in stand_ins and fifo_opens). A compiler jail needs it."""
