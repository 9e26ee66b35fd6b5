"""The profiles for firewalld and ufw open exactly the default ports."""

import configparser
from xml.etree import ElementTree

from omdiscd.configuration.config import NetworkSection
from omdiscd.configuration.sections import MigrationForm
from tests.support.paths import CHECKOUT

PROFILES = CHECKOUT / "packaging" / "firewall"


def expanded(protocol, text, dash):
    first, _, last = text.partition(dash)
    return {(protocol, port) for port in range(int(first), int(last or first) + 1)}


def test_both_profiles_have_the_default_ports():
    network, migration = NetworkSection(), MigrationForm()
    tcp = (network.peer_port, network.mfs_port, *range(migration.first_port, migration.last_port + 1))
    wanted = {("udp", network.discovery_port), ("udp", network.gossip_port), *(("tcp", port) for port in tcp)}
    service = ElementTree.parse(PROFILES / "firewalld.xml").iter("port")
    assert set().union(*(expanded(one.get("protocol"), one.get("port"), "-") for one in service)) == wanted
    (profile := configparser.ConfigParser()).read(PROFILES / "ufw")
    lists = (part.split("/") for part in profile["openMosix"]["ports"].split("|"))
    assert set().union(*(expanded(name, one, ":") for ports, name in lists for one in ports.split(","))) == wanted


def test_firewalld_lets_the_queries_of_a_switch_through():
    assert [one.get("value") for one in ElementTree.parse(PROFILES / "firewalld.xml").iter("protocol")] == ["igmp"]
