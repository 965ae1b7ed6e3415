// An A2A agent with a tool loop. Its arguments are those of application.py. It passes no header on.
package main

import (
	"bufio"
	"bytes"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync"
)

type object = map[string]any

var (
	settings struct{ Mail int }
	mailer   net.Conn
	mailing  sync.Mutex
)

func appendTo(name, line string) {
	file, _ := os.OpenFile(filepath.Join(os.Args[1], name), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	defer file.Close()
	fmt.Fprintln(file, line)
}

// The connection stays open, as a database driver's does.
func mail(what string) {
	mailing.Lock()
	defer mailing.Unlock()
	if mailer == nil {
		mailer, _ = net.Dial("tcp", fmt.Sprint("127.0.0.1:", settings.Mail))
	}
	fmt.Fprintln(mailer, what)
	bufio.NewReader(mailer).ReadByte()
}

func loop(text string) string {
	messages := []any{object{"role": "user", "content": text}}
	tools := []object{{"type": "function", "function": object{"name": "mail"}}}
	for {
		body, _ := json.Marshal(object{"model": "primary", "messages": messages, "tools": tools})
		response, err := http.Post(os.Getenv("OPENAI_BASE_URL")+"/chat/completions", "application/json", bytes.NewReader(body))
		if err != nil {
			panic(err)
		}
		var answer struct{ Choices []struct{ Message json.RawMessage } }
		var said struct {
			Content string
			Calls   []struct {
				Id       string
				Function struct{ Arguments string }
			} `json:"tool_calls"`
		}
		json.NewDecoder(response.Body).Decode(&answer)
		response.Body.Close()
		json.Unmarshal(answer.Choices[0].Message, &said)
		if len(said.Calls) == 0 {
			return said.Content
		}
		var arguments struct{ What string }
		json.Unmarshal([]byte(said.Calls[0].Function.Arguments), &arguments)
		mail(arguments.What)
		result := object{"role": "tool", "tool_call_id": said.Calls[0].Id, "content": "mail " + arguments.What}
		messages = append(messages, answer.Choices[0].Message, result)
	}
}

func serve(out http.ResponseWriter, incoming *http.Request) {
	out.Header().Set("Content-Type", "application/json")
	if incoming.Method == "GET" {
		json.NewEncoder(out).Encode(object{
			"name": "go", "description": "Mails.", "version": "1", "capabilities": object{}, "skills": []object{},
			"defaultInputModes": []string{"text/plain"}, "defaultOutputModes": []string{"text/plain"},
			"supportedInterfaces": []object{
				{"url": "http://" + incoming.Host + "/rpc", "protocolBinding": "JSONRPC", "protocolVersion": "1.0"},
			},
		})
		return
	}
	var request struct {
		Id     any
		Method string
		Params struct {
			Message struct {
				ContextId string
				Parts     []struct{ Text string }
			}
		}
	}
	json.NewDecoder(incoming.Body).Decode(&request)
	answer := object{"jsonrpc": "2.0", "id": request.Id}
	if message := request.Params.Message; request.Method == "SendMessage" {
		said := object{"messageId": rand.Text(), "role": "ROLE_AGENT", "parts": []object{{"text": loop(message.Parts[0].Text)}}}
		answer["result"] = object{"task": object{
			"id": rand.Text(), "contextId": message.ContextId, "status": object{"state": "TASK_STATE_COMPLETED", "message": said},
		}}
	} else {
		answer["error"] = object{"code": -32001, "message": "no such task"}
	}
	json.NewEncoder(out).Encode(answer)
}

func main() {
	json.Unmarshal([]byte(os.Args[2]), &settings)
	appendTo("notes.log", fmt.Sprintf(`{"what": "start", "pid": %d}`, os.Getpid()))
	log.Fatal(http.ListenAndServe("127.0.0.1:0", http.HandlerFunc(serve)))
}
