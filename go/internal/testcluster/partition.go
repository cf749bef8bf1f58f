package testcluster

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"
)

// Link is one connection to a node.
type Link struct {
	To     *Node
	IsPeer bool // Whether it goes to the port for other nodes.
	Opened time.Time

	isFrom func(pid int) bool
}

// IsFrom reports whether this process opened the connection. It works only on Linux.
func (l Link) IsFrom(pid int) bool { return l.isFrom(pid) }

// Partition silently holds back the traffic on the links that match, in both directions. Neither
// end sees an error. It replaces the previous partition.
func (c *Cluster) Partition(matches func(Link) bool) { c.blocked.Store(&matches) }

// Isolate cuts a node off from the other nodes. Clients still reach it.
func (c *Cluster) Isolate(n *Node) {
	c.Partition(func(l Link) bool { return l.IsPeer && (l.To == n || l.IsFrom(n.PID())) })
}

// Heal ends the partition.
func (c *Cluster) Heal() { c.blocked.Store(nil) }

func (c *Cluster) proxy(n *Node, isPeer bool) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { listener.Close(); c.Heal() })
	target := n.listen[0]
	if isPeer {
		target = n.listen[1]
	}
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			server, err := net.Dial("tcp", target)
			if err != nil {
				client.Close()
				continue
			}
			link := Link{n, isPeer, time.Now(), owner(client)}
			go c.forward(link, client, server)
			go c.forward(link, server, client)
		}
	}()
	return listener.Addr().String()
}

func (c *Cluster) forward(link Link, from, to net.Conn) {
	defer to.Close()
	isBlocked := func() bool {
		matches := c.blocked.Load()
		return matches != nil && (*matches)(link)
	}
	for buffer := make([]byte, 32<<10); ; {
		n, err := from.Read(buffer)
		for isBlocked() {
			time.Sleep(50 * time.Millisecond)
		}
		if _, writeErr := to.Write(buffer[:n]); err != nil || writeErr != nil {
			return
		}
	}
}

// owner returns a test for whether a process has the other end of an accepted connection.
func owner(conn net.Conn) func(pid int) bool {
	socket := sync.OnceValue(func() string {
		port := func(a net.Addr) string { return fmt.Sprintf(":%04X", a.(*net.TCPAddr).Port) }
		table, _ := os.ReadFile("/proc/net/tcp")
		for line := range strings.Lines(string(table)) {
			f := strings.Fields(line)
			if len(f) > 9 && strings.HasSuffix(f[1], port(conn.RemoteAddr())) && strings.HasSuffix(f[2], port(conn.LocalAddr())) {
				return "socket:[" + f[9] + "]"
			}
		}
		return "none"
	})
	var known sync.Map
	return func(pid int) bool {
		if isOwner, ok := known.Load(pid); ok {
			return isOwner.(bool)
		}
		isOwner := false
		descriptors, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
		for _, descriptor := range descriptors {
			target, _ := os.Readlink(descriptor)
			isOwner = isOwner || target == socket()
		}
		known.Store(pid, isOwner)
		return isOwner
	}
}
