package redis

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"net"
	"regexp"
	"slices"
	"strings"

	"github.com/redis/go-redis/v9"

	"github.com/gpupool/gpupool/internal/journal"
)

// Tasks share the network with Redis. Whoever can read the journal has every tenant's secrets, and whoever can write it is
// an admin. So a server connects as a stranger would, without a password or a certificate, and requires a refusal.

// requireClosed is checkClosed until that has passed once, if the options ask for it.
func (j *Journal) requireClosed(ctx context.Context) error {
	if !j.opts.RefuseOpen || j.knownClosed.Load() {
		return nil
	}
	err := j.logIfTolerated(j.checkClosed(ctx))
	j.knownClosed.Store(err == nil)
	return err
}

var replicaLine = regexp.MustCompile(`(?m)^slave\d+:ip=([^,]+),port=(\d+)`)

// checkClosed tries the primary, its replicas, the sentinels and what else the client discovers. Only the primary must be reachable.
func (j *Journal) checkClosed(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	if _, err := j.readMetadata(ctx); err != nil {
		return err
	}
	node, err := j.node(ctx)
	if err != nil {
		return err
	}
	primary, err := j.addressOf(ctx, node)
	if err != nil {
		return err
	}
	info := node.Info(ctx).Val() // It is empty if this user may not run INFO.
	useTLS := j.address.TLSConfig != nil
	host, _, err := net.SplitHostPort(primary)
	isSocket := err != nil
	if isSocket {
		host = "localhost"
	} else if open, err := j.answersStranger(ctx, primary, useTLS); err != nil {
		return err
	} else if open {
		return j.openError(primary)
	}
	// A Redis that is reached by a socket or by TLS may have a plain port as well. Another Redis may have that number here.
	if port := infoField(info, "tcp_port"); (isSocket || useTLS) && port != "" && port != "0" {
		plain := net.JoinHostPort(host, port)
		if open, _ := j.answersStranger(ctx, plain, false); open && strangersRunID(ctx, plain) == infoField(info, "run_id") {
			return j.openError(plain)
		}
	}
	for _, m := range replicaLine.FindAllStringSubmatch(info, -1) {
		replica := net.JoinHostPort(m[1], m[2])
		if open, _ := j.answersStranger(ctx, replica, useTLS); open {
			return j.openError(replica)
		}
	}
	if j.address.MasterName != "" {
		for _, addr := range j.address.Addrs {
			if err := j.checkSentinelClosed(ctx, addr); err != nil {
				return err
			}
		}
	}
	return j.checkDiscoveredClosed(ctx)
}

// addressOf returns the HOST:PORT or the socket of a node. With Sentinel, only a connection tells.
func (j *Journal) addressOf(ctx context.Context, node *redis.Client) (string, error) {
	o := node.Options()
	if j.address.MasterName == "" {
		return o.Addr, nil
	}
	conn, err := o.Dialer(ctx, "tcp", o.Addr)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	return conn.RemoteAddr().String(), nil
}

func (j *Journal) openError(addr string) error {
	return journal.Wrapf(ErrOpenToStrangers, journal.ErrFailed, "journal %s: Redis at %s answers without a password, "+
		"so any task could read all tenants' secrets and make itself an admin. Set requirepass and masterauth on every Redis node "+
		"(beside ACL users too), and put the password in the file that journal.password_file names", j.name, addr)
}

// checkSentinelClosed refuses a sentinel that strangers can point at a Redis of their own, to which the server would then
// send its password.
func (j *Journal) checkSentinelClosed(ctx context.Context, addr string) error {
	c := newStranger(addr, j.address.TLSConfig != nil)
	defer c.Close()
	if err := c.Do(ctx, "sentinel", "remove", rand.Text()).Err(); !redis.HasErrorPrefix(err, "No such master") { // No primary has that name.
		return nil
	}
	return journal.Wrapf(ErrOpenToStrangers, journal.ErrFailed, "journal %s: the sentinel at %s answers without a password, "+
		"so any task could send the servers to a Redis of its own. Set requirepass on every sentinel, "+
		"and put the password in the file that journal.sentinel_password_file names", j.name, addr)
}

// probeOptions are for a client that tries an address once.
func probeOptions(addr string) *redis.Options {
	return &redis.Options{
		Addr: addr, Protocol: 2, MaxRetries: -1, DialerRetries: 1, DisableIdentity: true, ContextTimeoutEnabled: true,
		DialTimeout: dialTimeout, ReadTimeout: callTimeout,
	}
}

func newStranger(addr string, useTLS bool) *redis.Client {
	o := probeOptions(addr)
	if useTLS {
		o.TLSConfig = &tls.Config{InsecureSkipVerify: true} //nolint:gosec // A stranger would not verify, and it sends no secret.
	}
	return redis.NewClient(o)
}

func strangersRunID(ctx context.Context, addr string) string {
	c := newStranger(addr, false)
	defer c.Close()
	return infoField(c.Info(ctx, "server").Val(), "run_id")
}

// answersStranger reports whether a node lets a stranger read or write the journal, or manage its users. It changes nothing.
// It fails only if the node cannot be reached.
func (j *Journal) answersStranger(ctx context.Context, addr string, useTLS bool) (bool, error) {
	c := newStranger(addr, useTLS)
	defer c.Close()
	absent := j.keys.file + rand.Text()
	for _, command := range [][]any{
		{"get", absent}, {"hget", j.keys.meta, "version"}, {"xrange", j.keys.records, "0", "0"},
		{"del", absent}, {"eval", "return 1", 1, j.keys.meta}, {"acl", "users"},
	} {
		var reply redis.Error
		var network *net.OpError
		switch err := c.Do(ctx, command...).Err(); {
		case err == nil || errors.Is(err, redis.Nil) || passedAuthentication(err):
			return true, nil
		case errors.As(err, &reply):
		case errors.As(err, &network) && (network.Op == "dial" || network.Timeout()):
			return false, err
		default: // It has hung up, as it does without a client certificate.
			return false, nil
		}
	}
	return false, nil
}

// passedAuthentication reports whether Redis gives this error only after it has checked the user's permissions
// (processCommand in its server.c).
func passedAuthentication(err error) bool {
	return slices.ContainsFunc([]string{"MOVED", "ASK ", "CLUSTERDOWN", "LOADING", "MASTERDOWN", "READONLY", "BUSY", "MISCONF", "NOREPLICAS"},
		func(prefix string) bool { return strings.HasPrefix(err.Error(), prefix) })
}
