//go:build !linux

package fence

import "errors"

func attachFilter(string, []Device) error { return errors.New("device cgroups need Linux") }

func attachSecondFilter(dir string, deny []Device) error { return attachFilter(dir, deny) }

func detachSecondFilter(string) error { return nil }
