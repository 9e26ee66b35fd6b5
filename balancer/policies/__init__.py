"""Balancing policies. All implement `Policy` and get the same `View`."""

from balancer.policies.interface import Policy
from balancer.policies.mosix import MosixPolicy
from balancer.policies.none import NonePolicy
from balancer.policies.opportunity import OpportunityPolicy
from balancer.policies.ours import OursPolicy
from balancer.policies.placement_only import BestInViewPolicy
from balancer.policies.two_choices import TwoChoicesPolicy

POLICIES: dict[str, Policy] = {
    policy.name: policy
    for policy in (
        OursPolicy(),
        MosixPolicy(),
        OpportunityPolicy(),
        TwoChoicesPolicy(),
        BestInViewPolicy(),
        NonePolicy(),
    )
}


def policy_named(name: str) -> Policy:
    """Return the named policy, or raise ValueError listing the valid names."""
    try:
        return POLICIES[name]
    except KeyError:
        raise ValueError(f"no policy {name!r}; there are {', '.join(sorted(POLICIES))}") from None
