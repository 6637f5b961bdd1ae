package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"

	core "k8s.io/api/core/v1"
)

// SharedHome describes a cluster with kubernetes.shared_home, as seen from the server's machine.
type SharedHome struct {
	Namespace string // for the probe pods; empty: gpupool
	Image     string // with sh and chroot; empty: busybox
	Binary    string // the path of gpupool
	Listen    string // server.listen
}

// listSubjectsScript prints the subjects to compare across nodes, one per line: "user NAME" or "home PATH". It includes
// the owners of /home/*, because a directory service may not enumerate its users.
const listSubjectsScript = `{ getent passwd | awk -F: '$3 >= 1000 && $3 < 60000 {print "user " $1; print "home " $6}'
  for d in /home/*/; do [ -d "$d" ] && stat -c 'user %U' "$d" && echo "home ${d%/}"; done; } | grep -vx 'user UNKNOWN' | sort -u | head -n 500`

// fingerprintScript prints a value to compare for each subject in $1: a user's UID, a home's owner and inode, a
// binary's checksum, or whether a node's name resolves. The inode tells a shared directory from a copy, because a
// network file system shows the same inode number on all its clients.
const fingerprintScript = `PATH=/usr/sbin:/usr/bin:/sbin:/bin; echo "$1" | while read -r kind name; do
  case $kind in
  user) value=$(id -u "$name") ;;
  home) value=$(stat -L -c 'owner %u, inode %i' "$name") ;;
  binary) value=$(sha256sum <"$name" | cut -c -12) ;;
  node) value=$(getent ahosts "$name" >/dev/null && echo resolves) ;;
  esac 2>/dev/null
  echo "$kind $name: ${value:-missing}"
done`

// ExamineHomes adds the checks of shared homes to a cluster's report. It runs a short pod on each node.
func ExamineHomes(ctx context.Context, api APIServer, o SharedHome, r Report) Report {
	x := &clusterChecker{Context: ctx, api: api} // The checker also serves as the context of its calls.
	homes := x.checkSharedHomes(o)
	r.add("Cluster", "homes", homes)
	r.add("Cluster", "listen", checkListenAddress(o.Listen))
	if homes.Level == Fail {
		r.Verdict = "tasks without an image cannot run on every node yet"
	}
	return r
}

func checkListenAddress(listen string) Result {
	host, _, _ := net.SplitHostPort(listen)
	if listen == "" || host == "localhost" || net.ParseIP(host).IsLoopback() {
		return warn("other nodes cannot reach the server at %s, which gpupool login and Slurm jobs of several nodes need: "+
			"set server.listen and server.tls", cmp.Or(listen, "its default address"))
	}
	return ok("other nodes can be pointed to %s", listen)
}

// checkSharedHomes compares every node with this machine. It lists the subjects here, runs fingerprintScript on them
// both here and on each node, and reports the lines that differ. For example, "user ann: 1001" here and "user ann:
// 1002" on a node mean that the UIDs do not match.
func (cc *clusterChecker) checkSharedHomes(o SharedHome) Result {
	var list core.NodeList
	_, nodesErr := cc.get("/api/v1/nodes", &list)
	listed, _ := exec.CommandContext(cc, "sh", "-c", listSubjectsScript).Output() // A machine may have no users.
	subjects := string(listed) + "binary " + o.Binary
	var names []string
	for _, n := range list.Items {
		names = append(names, n.Name)
		subjects = subjects + "\nnode " + n.Name
	}
	local, localErr := exec.CommandContext(cc, "sh", "-c", fingerprintScript, "sh", subjects).Output()
	if err := cmp.Or(nodesErr, localErr); err != nil {
		return warn("the nodes cannot be compared: %s", brief(err))
	}
	differences := make([][]string, len(names))
	var probes sync.WaitGroup
	for i, name := range names {
		probes.Go(func() {
			remote, err := cc.probe(o, name, subjects, string(local))
			differences[i] = describeDifferences(name, string(local), remote)
			if err != nil {
				differences[i] = []string{fmt.Sprintf("%s could not be checked: %s", name, brief(err))}
			}
		})
	}
	probes.Wait()
	if all := slices.Concat(differences...); len(all) > 0 {
		return fail(Degraded, "%s between this machine and the nodes: %s", plural(len(all), "difference"), all[0]).withDetail(all...)
	}
	if slices.ContainsFunc(names, func(name string) bool { return strings.Contains(string(local), "\nnode "+name+": missing") }) {
		return warn("the nodes match, but their names do not resolve, which torchrun needs: add them to /etc/hosts on each")
	}
	return ok("%s have the same users, homes and %s as this machine", plural(len(names), "node"), o.Binary)
}

// describeDifferences pairs each differing line of a node's fingerprintScript output with this machine's value.
func describeDifferences(node, local, remote string) (out []string) {
	for line := range strings.Lines(remote) {
		subject, value, _ := strings.Cut(strings.TrimSpace(line), ": ")
		// Find the line of local that starts with the same subject.
		_, rest, _ := strings.Cut("\n"+local, "\n"+subject+": ")
		expected, _, _ := strings.Cut(rest, "\n")
		out = append(out, fmt.Sprintf("%s on %s: %s; here: %s", subject, node, value, expected))
	}
	return out
}

// probe runs fingerprintScript in a pod on node, and returns the output lines that are not in local. The pod reports
// them in its termination message.
func (cc *clusterChecker) probe(o SharedHome, node, subjects, local string) (string, error) {
	type object = map[string]any
	// The pod mounts the node's root at /node, and runs the script in a chroot there.
	command := []string{
		"sh", "-c", `exec chroot /node /bin/sh -c "$0" sh "$@" >/dev/termination-log`,
		fingerprintScript + ` | grep -vxF -e "$2" | head -n 30`, // $0
		subjects,                 // $1
		strings.TrimSpace(local), // $2
	}
	for i := range command {
		command[i] = strings.ReplaceAll(command[i], "$", "$$") // Kubernetes would expand $(NAME).
	}
	spec := object{
		"nodeName":                     node,
		"restartPolicy":                "Never",
		"hostNetwork":                  true,
		"automountServiceAccountToken": false,
		"tolerations":                  []object{{"operator": "Exists"}},
		"volumes":                      []object{{"name": "node", "hostPath": object{"path": "/"}}},
		"containers": []object{{
			"name": "probe", "image": cmp.Or(o.Image, "docker.io/library/busybox:stable"), "command": command,
			"volumeMounts":    []object{{"name": "node", "mountPath": "/node", "readOnly": true, "mountPropagation": "HostToContainer"}},
			"securityContext": object{"runAsUser": 0, "capabilities": object{"drop": []string{"ALL"}, "add": []string{"SYS_CHROOT"}}},
		}},
	}
	var pod core.Pod
	path := "/api/v1/namespaces/" + cmp.Or(o.Namespace, serverName) + "/pods"
	if _, err := cc.api.Request(cc, http.MethodPost, path, object{"apiVersion": "v1", "kind": "Pod", "metadata": object{"generateName": "gpupool-doctor-"}, "spec": spec}, &pod); err != nil {
		return "", err
	}
	path += "/" + pod.Name
	defer cc.api.Request(context.WithoutCancel(cc), http.MethodDelete, path, nil, nil) //nolint:errcheck // a pod that is left has ended, and holds nothing
	for deadline := time.Now().Add(2 * time.Minute); !succeeded(&pod); time.Sleep(500 * time.Millisecond) {
		if pod.Status.Phase == core.PodFailed || time.Now().After(deadline) {
			return "", errors.New("its probe pod is " + string(pod.Status.Phase))
		}
		if _, err := cc.get(path, &pod); err != nil {
			return "", err
		}
	}
	return pod.Status.ContainerStatuses[0].State.Terminated.Message, nil
}

func succeeded(p *core.Pod) bool {
	return p.Status.Phase == core.PodSucceeded &&
		len(p.Status.ContainerStatuses) > 0 &&
		p.Status.ContainerStatuses[0].State.Terminated != nil
}
