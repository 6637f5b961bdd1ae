//go:build !linux

package openai

import "net"

func writableBytes(net.Conn) int { return 0 }
