package nodetest

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
)

// The images on every node. gpupool:2 is the same image as gpupool:latest, for upgrades.
const (
	Busybox      = "busybox:1"
	Python       = "python:1"     // the machine's own /usr, with python3 and bash
	NextPython   = "python:2"     // the same image
	Distroless   = "distroless:1" // the machine's own /usr, and no /bin/sh
	Gpupool      = "gpupool:latest"
	OldGpupool   = "gpupool:old"           // runs the file gpupool of Cluster.Scratch, which a test must put there
	MissingImage = "127.0.0.1:5999/none:1" // cannot be pulled: nothing listens there on a node
)

// writeImages writes all images into one archive, in the format of docker save.
func writeImages(file, busybox, scratch string) error {
	program, err := os.ReadFile(busybox)
	if err != nil {
		return err
	}
	applets, err := exec.Command(busybox, "--list").Output()
	if err != nil {
		return err
	}
	links := map[string]string{"lib": "/.host/usr/lib", "lib64": "/.host/usr/lib64"}
	for applet := range strings.FieldsSeq(string(applets)) {
		links["bin/"+applet] = "busybox"
	}
	delete(links, "bin/busybox")
	base := archive([]string{"bin", "etc", "tmp"}, map[string][]byte{"bin/busybox": program}, links)
	python := archive(nil, nil, map[string]string{"usr": "/.host/usr", "bin/bash": "/usr/bin/bash"})
	distroless := archive(nil, nil, map[string]string{"usr": "/.host/usr", "lib": "/.host/usr/lib", "lib64": "/.host/usr/lib64"})
	gpupool := archive([]string{"usr", "usr/bin"}, nil, map[string]string{"usr/bin/gpupool": "/.host/gpupool"})
	old := archive([]string{"usr", "usr/bin"}, nil, map[string]string{"usr/bin/gpupool": filepath.Join(scratch, "gpupool")})

	const path = "PATH=/usr/bin:/bin"
	server := object{ // as in deploy/package/Containerfile
		"Env": []string{path, "GPUPOOL_DATA=/var/lib/gpupool"}, "Volumes": object{"/var/lib/gpupool": object{}}, "Entrypoint": []string{"gpupool"},
	}
	files, manifest := map[string][]byte{}, []object{}
	add := func(data []byte) string {
		name := fmt.Sprintf("%x", sha256.Sum256(data))
		files[name] = data
		return name
	}
	for _, image := range []struct {
		tags   []string
		layers [][]byte
		config object
	}{
		{[]string{"pause:1"}, [][]byte{base}, object{"Entrypoint": []string{"/bin/sh", "-c", "trap exit TERM INT; sleep 2147483647 & wait"}}},
		{[]string{Busybox}, [][]byte{base}, object{"Env": []string{path}, "Cmd": []string{"sh"}}},
		{[]string{Python, NextPython}, [][]byte{base, python}, object{"Env": []string{path}, "Cmd": []string{"python3"}}},
		{[]string{Distroless}, [][]byte{distroless}, object{"Env": []string{path}}},
		{[]string{Gpupool, "gpupool:2"}, [][]byte{base, gpupool}, server},
		{[]string{OldGpupool}, [][]byte{base, old}, server},
	} {
		var layers, digests []string
		for _, layer := range image.layers {
			name := add(layer)
			layers = append(layers, name)
			digests = append(digests, "sha256:"+name)
		}
		config := object{
			"architecture": runtime.GOARCH,
			"os":           "linux",
			"config":       image.config,
			"rootfs":       object{"type": "layers", "diff_ids": digests},
		}
		manifest = append(manifest, object{"Config": add(marshal(config)), "RepoTags": image.tags, "Layers": layers})
	}
	files["manifest.json"] = marshal(manifest)
	return os.WriteFile(file, archive(nil, files, nil), 0o600)
}

// archive returns a tar file with directories, executable files and symbolic links.
func archive(dirs []string, files map[string][]byte, links map[string]string) []byte {
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	var errs []error
	for _, name := range dirs {
		mode := int64(0o755)
		if name == "tmp" {
			mode = 0o1777
		}
		errs = append(errs, w.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: name + "/", Mode: mode}))
	}
	for _, name := range slices.Sorted(maps.Keys(files)) {
		errs = append(errs, w.WriteHeader(&tar.Header{Name: name, Mode: 0o755, Size: int64(len(files[name]))}))
		_, err := w.Write(files[name])
		errs = append(errs, err)
	}
	for _, name := range slices.Sorted(maps.Keys(links)) {
		errs = append(errs, w.WriteHeader(&tar.Header{Typeflag: tar.TypeSymlink, Name: name, Linkname: links[name], Mode: 0o777}))
	}
	if err := errors.Join(append(errs, w.Close())...); err != nil {
		panic(err) // the headers are valid, and a buffer accepts every write
	}
	return out.Bytes()
}

func marshal(x any) []byte {
	text, err := json.Marshal(x)
	if err != nil {
		panic(err) // it only gets maps, slices and strings
	}
	return text
}

// runtimeSpec returns containerd's default OCI runtime spec with the mounts that every container gets. The images link
// to those under /.host, because copying gpupool and Python into layers would cost each node several seconds of CPU.
func (c *Cluster) runtimeSpec() ([]byte, error) {
	text, err := exec.Command(filepath.Join(c.dir, "links", "debian", "usr", "bin", "ctr"), "oci", "spec").Output()
	if err != nil {
		return nil, fmt.Errorf("ctr oci spec: %w", err)
	}
	var spec object
	if err := json.Unmarshal(text, &spec); err != nil {
		return nil, err
	}
	process, _ := spec["process"].(object)
	delete(process, "rlimits") // without a base spec, CRI sets none either
	mounts, _ := spec["mounts"].([]any)
	bind := func(source, destination, mode string) {
		mounts = append(mounts, object{"destination": destination, "type": "bind", "source": source, "options": []string{"bind", mode}})
	}
	bind("/usr", "/.host/usr", "ro")
	bind("/run/gpupool-binary", "/.host/gpupool", "ro")
	bind("/run/scratch", c.Scratch, "rw")
	for i, dir := range c.options.Mounts {
		if !strings.HasPrefix(dir+"/", "/usr/") {
			bind(fmt.Sprint("/run/mount", i), dir, "ro")
		}
	}
	spec["mounts"] = mounts
	return marshal(spec), nil
}
