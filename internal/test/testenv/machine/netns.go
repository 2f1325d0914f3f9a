package machine

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
)

// This file makes network namespaces, and with them other hosts: for tests and measurements on one machine. Only root
// may do this.

// Network is another host: what runs there reaches this machine over a link of Ethernet, with segments of its size.
type Network struct {
	Host  string // this machine's address, as that host sees it
	Guest string // that host's address, as this machine sees it
	name  string
	link  string // this machine's end of the link
}

var networks atomic.Int64

// NewNetwork makes one. Of what a connection has received and nobody has read, its kernel keeps at most so many bytes (tcp_rmem),
// with what they take besides. It needs the program ip.
func NewNetwork(unread int) (*Network, error) {
	if os.Geteuid() != 0 {
		return nil, errors.New("only root can create a network namespace: run this as root")
	}
	number := networks.Add(1)
	id := fmt.Sprintf("%d-%d", os.Getpid()%100_000, number)
	subnet := fmt.Sprintf("10.%d.%d", 100+number%100, os.Getpid()%250)
	n := &Network{Host: subnet + ".1", Guest: subnet + ".2", name: "relay-" + id, link: "r" + id}
	if err := run("ip netns add " + n.name); err != nil {
		return nil, err
	}
	for _, command := range []string{
		"ip link add " + n.link + " type veth peer name eth0 netns " + n.name,
		"ip address add " + n.Host + "/24 dev " + n.link,
		"ip link set " + n.link + " up",
		"ip -netns " + n.name + " address add " + n.Guest + "/24 dev eth0",
		"ip -netns " + n.name + " link set eth0 up",
		"ip -netns " + n.name + " link set lo up",
	} {
		if err := run(command); err != nil {
			return nil, errors.Join(err, n.Close())
		}
	}
	buffer := fmt.Sprintf("net.ipv4.tcp_rmem=4096 %d %d", min(unread, 128<<10), unread)
	if err := output(exec.Command("ip", "netns", "exec", n.name, "sysctl", "-qw", buffer)); err != nil {
		return nil, errors.Join(err, n.Close())
	}
	return n, nil
}

// Close ends the host, and its link.
func (n *Network) Close() error { return run("ip netns delete " + n.name) }

// Wrap is the command that runs a program there.
func (n *Network) Wrap(program string, args ...string) (path string, wrapped []string) {
	return "ip", append([]string{"netns", "exec", n.name, program}, args...)
}

// Throttle limits the link in both directions to rates as tc writes them (32kbit), by a token bucket in front of which
// 16 KiB wait.
func (n *Network) Throttle(toGuest, toHost string) error {
	const bucket = " root tbf burst 2k limit 16k rate "
	return errors.Join(run("tc qdisc replace dev "+n.link+bucket+toGuest), run("tc -netns "+n.name+" qdisc replace dev eth0"+bucket+toHost))
}

// Cut loses everything on the link, until it is taken back.
func (n *Network) Cut(on bool) error {
	return run("ip link set " + n.link + map[bool]string{true: " down", false: " up"}[on])
}

// run runs a command whose words have no spaces.
func run(command string) error {
	words := strings.Fields(command)
	return output(exec.Command(words[0], words[1:]...))
}

func output(cmd *exec.Cmd) error {
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", strings.Join(cmd.Args, " "), err, out)
	}
	return nil
}
