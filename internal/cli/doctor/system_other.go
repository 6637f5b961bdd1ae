//go:build !linux

package doctor

import "errors"

func readClock() (Clock, error) { return Clock{}, errors.New("it is available only on Linux") }

func statFS(string) (uint64, string) { return 0, "" }
