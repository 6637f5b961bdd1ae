package doctor

import (
	"testing"
	"testing/fstest"
)

// The files are those of selinuxfs: a boolean has its current and its pending value (security/selinux/selinuxfs.c).
func TestSELinux(t *testing.T) {
	for _, c := range []struct {
		enforce, devices string
		denied           bool
	}{{"1", "0 0", true}, {"1", "0 1", true}, {"1", "1 1", false}, {"0", "0 0", false}} {
		e := &hostChecker{opts: Options{System: System{FS: fstest.MapFS{
			"sys/fs/selinux/enforce":                        {Data: []byte(c.enforce)},
			"sys/fs/selinux/booleans/container_use_devices": {Data: []byte(c.devices)},
		}}}}
		if got := e.selinuxDeniesDevices(); got != c.denied {
			t.Errorf("%+v: denied is %t", c, got)
		}
	}
}
