package controlplane

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// The Kubernetes versions that scripts/controlplane.sh installs.
const (
	OldestSupportedVersion = "1.32.3" // the oldest minor version that gpupool supports
	NewestPackagedVersion  = "1.34.3" // the newest that conda-forge packages
	SourceBuiltVersion     = "1.37"   // built from source on request, without a kubelet
)

// DefaultVersion is the version in $GPUPOOL_KUBERNETES, or else NewestPackagedVersion.
func DefaultVersion() string { return cmp.Or(os.Getenv("GPUPOOL_KUBERNETES"), NewestPackagedVersion) }

// ErrNotBuilt means that a program of the control plane is not installed.
var ErrNotBuilt = errors.New("the Kubernetes control plane is not installed: make test-kubernetes does that, once")

// SourceBuildDir returns the directory of the programs that are built from source.
func SourceBuildDir() (string, error) { return InstallDir("controlplane", "built") }

// InstallDir returns the directory dir of gpupool's cache, provided that it contains file.
func InstallDir(dir, file string) (string, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	dir = filepath.Join(cache, "gpupool", dir)
	if _, err := os.Stat(filepath.Join(dir, file)); err != nil {
		return "", fmt.Errorf("%w (%w)", ErrNotBuilt, err)
	}
	return dir, nil
}

// Binaries returns the directory of kube-apiserver and the other programs of a version.
func Binaries(version string) (string, error) {
	switch version {
	case SourceBuiltVersion:
		return InstallDir("controlplane", Controller)
	case OldestSupportedVersion, NewestPackagedVersion:
		return InstallDir(filepath.Join("kubernetes", version, "bin"), Controller)
	}
	return "", fmt.Errorf("there is no control plane of version %q: use %s, %s or %s",
		version, OldestSupportedVersion, NewestPackagedVersion, SourceBuiltVersion)
}
