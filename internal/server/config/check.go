package config

import (
	"cmp"
	"fmt"
	"net"
	"net/url"
	"path"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/input"
)

// Check validates each key against its tags, and then applies the rules that tags cannot express.
// It leaves out the entries of lists (entries.go). Parse calls it; call it again after overriding values with flags.
func (c Config) Check() error {
	if err := walk(&c, "", checkTags); err != nil {
		return err
	}
	return cmp.Or(
		c.Server.checkListen(),
		c.Server.checkCORS(),
		c.Kubernetes.check(),
		c.Queue.ScaleOut.check(),
		c.Journal.check(),
		c.checkContainers(),
		c.Tracing.check(),
		c.Server.TLS.check(),
		c.Auth.check(),
		c.Tasks.check(),
		checkHosts("tasks.webhooks.allow", c.Tasks.Webhooks.Allow),
		checkHosts("media_hosts", c.MediaHosts),
		c.Elastic.check(),
		c.Allocation.check(),
	)
}

// checkTags validates a value against its enum and range tags.
func checkTags(key string, f reflect.StructField, v reflect.Value) error {
	if v.Kind() == reflect.Pointer {
		if v.IsNil() {
			return nil
		}
		v = v.Elem()
	}
	if enum := f.Tag.Get("enum"); enum != "" && !slices.Contains(strings.Split(enum, ","), v.String()) {
		choices := strings.Split(strings.TrimPrefix(enum, ","), ",") // A leading comma allows the empty value.
		last := len(choices) - 1
		return keyErrorf(key, "expected %s or %s, got %q", strings.Join(choices[:last], ", "), choices[last], v)
	}
	from, to, ok := strings.Cut(f.Tag.Get("range"), "..")
	if !ok {
		return nil
	}
	low := reflect.New(v.Type()).Elem()
	high := reflect.New(v.Type()).Elem()
	if err := cmp.Or(input.SetText(low, from), input.SetText(high, to)); err != nil {
		return err
	}
	number := func(x reflect.Value) float64 { return x.Convert(reflect.TypeFor[float64]()).Float() }
	if !(number(v) >= number(low) && number(v) <= number(high)) { // This form also rejects NaN.
		return keyErrorf(key, "expected %s to %s, got %v", from, to, v)
	}
	return nil
}

// checkListen rejects a malformed listen address. The port may be a service name.
func (s Server) checkListen() error {
	_, port, err := net.SplitHostPort(s.Listen)
	number, parseErr := strconv.Atoi(port)
	portOutOfRange := parseErr == nil && (number < 0 || number > 65535)
	if s.Listen != "" && (err != nil || strings.Contains(s.Listen, "/") || portOutOfRange) {
		return keyErrorf("server.listen", "expected HOST:PORT, such as 127.0.0.1:8470 for this machine or :8470 for all, got %q", s.Listen)
	}
	return nil
}

// checkCORS accepts origins in the form that browsers send them.
func (s Server) checkCORS() error {
	for _, origin := range s.CORSOrigins {
		u, err := url.Parse(origin)
		if origin != "*" && (err != nil || u.Host == "" || origin != u.Scheme+"://"+u.Host) {
			return keyErrorf("server.cors_origins", "expected an origin such as https://chat.example.org (no path), or *, got %q", origin)
		}
	}
	return nil
}

// poolChecker returns the check of each pool in turn. known has the names of all pools of the file.
func (c Config) poolChecker(known map[string]bool) func(string, *Pool) error {
	seen := map[string]bool{}
	return func(key string, p *Pool) error {
		p.Mode = cmp.Or(p.Mode, string(work.Dynamic))
		switch {
		case p.Name == "" || strings.ContainsAny(p.Name, " \t\n/"):
			return keyErrorf(key+".name", "expected one word without spaces or slashes, got %q", p.Name)
		case seen[p.Name]:
			return keyErrorf(key+".name", "pool %s is named twice", p.Name)
		}
		seen[p.Name] = true
		for _, pattern := range p.Hosts {
			if _, err := path.Match(pattern, ""); err != nil {
				return keyErrorf(key+".hosts", "expected a pattern with *, ? or [a-z], got %q", pattern)
			}
		}
		for i := range p.TimeLimits {
			if err := walk(&p.TimeLimits[i], fmt.Sprintf("%s.time_limits[%d].", key, i), checkTags); err != nil {
				return err
			}
		}
		return cmp.Or(walk(p, key+".", checkTags), c.checkRules(key, p), p.checkLending(key+".borrow_from", known))
	}
}

// checkLending validates borrow_from against the known pool names.
func (p Pool) checkLending(key string, known map[string]bool) error {
	for k, from := range p.BorrowFrom {
		switch {
		case from == p.Name:
			return keyErrorf(key, "pool %s cannot borrow from itself", from)
		case !known[from]:
			return keyErrorf(key, "pool %q is not among the pools of this file", from)
		case slices.Contains(p.BorrowFrom[:k], from):
			return keyErrorf(key, "pool %s is named twice", from)
		}
	}
	return nil
}

func (k Kubernetes) check() error {
	host, _, err := net.SplitHostPort(k.Webhook)
	if k.Webhook != "" && (err != nil || host == "" || net.ParseIP(host).IsUnspecified()) {
		return keyErrorf("kubernetes.webhook",
			"expected an address that the API server can reach, such as 10.0.0.5:8471, got %q", k.Webhook)
	}
	return nil
}

func neighbourChecker() func(string, *Neighbour) error {
	seen := map[string]bool{}
	return func(key string, n *Neighbour) error {
		n.Lease = cmp.Or(n.Lease, Duration(5*time.Minute))
		keyPrefix := key + "."
		switch {
		case n.Name == "" ||
			strings.Trim(n.Name, "abcdefghijklmnopqrstuvwxyz0123456789") != "" || // it has other characters
			len(n.Name) > 63 ||
			seen[n.Name]:
			return keyErrorf(keyPrefix+"name", "expected a unique name of lower-case letters and digits, got %q", n.Name)
		case n.Kubeconfig == "":
			return keyErrorf(keyPrefix+"kubeconfig", "expected the kubeconfig file of cluster %s", n.Name)
		case len(n.Namespaces) == 0:
			return keyErrorf(keyPrefix+"namespaces", "expected the namespaces whose jobs may run in %s", n.Name)
		}
		seen[n.Name] = true
		return cmp.Or(walk(n, keyPrefix, checkTags), checkNamespaces(keyPrefix+"namespaces", n.Namespaces))
	}
}

func (s ScaleOut) check() error {
	if len(s.Command) > 0 && s.Command[0] == "" {
		return keyErrorf("queue.scale_out.command", "its first word is empty: give the program to run")
	}
	if s.Webhook != "" && !isHTTPURL(s.Webhook) {
		// The URL is omitted because it may contain a secret.
		return keyErrorf("queue.scale_out.webhook", "expected an address such as https://example.org/scale-out")
	}
	return nil
}

func (a Allocation) check() error {
	for _, x := range []struct{ name, got string }{{"smallest_slice", a.SmallestSlice}, {"largest_slice", a.LargestSlice}} {
		// Accept a fraction, which sets Milli (thousandths of a GPU), or exactly one whole GPU.
		if r, err := work.ParseGPUs(x.got); err != nil || r.Milli == 0 && r.GPUs != 1 {
			return keyErrorf("allocation."+x.name, "expected a fraction such as 1/7 or 0.5, got %q", x.got)
		}
	}
	return nil
}

func isHTTPURL(text string) bool {
	u, err := url.Parse(text)
	return err == nil && (u.Scheme == "http" || u.Scheme == "https") && u.Host != ""
}
