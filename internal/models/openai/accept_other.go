//go:build !linux

package openai

import (
	"net"
	"time"
)

func acceptDelay(net.Conn) time.Duration { return 0 }
