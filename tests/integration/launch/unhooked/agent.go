// An A2A agent that asks a model, pays at a shop and asks again. With TRACES, it passes traceparent on.
package main

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/json"
	"log"
	"net/http"
	"os"
)

type object = map[string]any

func post(incoming *http.Request, url string, body object, answer any) {
	text, _ := json.Marshal(body)
	request, _ := http.NewRequest("POST", url, bytes.NewReader(text))
	request.Header.Set("Content-Type", "application/json")
	if os.Getenv("TRACES") != "" {
		request.Header.Set("traceparent", incoming.Header.Get("traceparent"))
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		panic(err)
	}
	defer response.Body.Close()
	json.NewDecoder(response.Body).Decode(answer)
}

func ask(incoming *http.Request, prompt string) string {
	var answer struct{ Choices []struct{ Message struct{ Content string } } }
	body := object{"model": "gpt-4o", "messages": []object{{"role": "user", "content": prompt}}}
	post(incoming, os.Getenv("OPENAI_BASE_URL")+"/chat/completions", body, &answer)
	return answer.Choices[0].Message.Content
}

func serve(out http.ResponseWriter, incoming *http.Request) {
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
		plan := ask(incoming, message.Parts[0].Text)
		var paid struct{ Receipt string }
		post(incoming, cmp.Or(os.Getenv("DHP_RECORD_SHOP_URL"), os.Getenv("SHOP"))+"/pay", object{"amount": 5}, &paid)
		parts := []object{{"text": ask(incoming, plan+" "+paid.Receipt)}}
		answer["result"] = object{"task": object{
			"id": rand.Text(), "contextId": message.ContextId, "status": object{"state": "TASK_STATE_COMPLETED"},
			"artifacts": []object{{"artifactId": "answer", "parts": parts}},
		}}
	} else {
		answer["error"] = object{"code": -32001, "message": "no such task"}
	}
	out.Header().Set("Content-Type", "application/json")
	json.NewEncoder(out).Encode(answer)
}

func main() {
	address := "127.0.0.1:" + os.Args[1]
	http.HandleFunc("/rpc", serve)
	http.HandleFunc("/.well-known/agent-card.json", func(out http.ResponseWriter, _ *http.Request) {
		out.Header().Set("Content-Type", "application/json")
		json.NewEncoder(out).Encode(object{
			"name": "go", "description": "Pays.", "version": "1", "capabilities": object{}, "skills": []object{},
			"defaultInputModes": []string{"text/plain"}, "defaultOutputModes": []string{"text/plain"},
			"supportedInterfaces": []object{
				{"url": "http://" + address + "/rpc", "protocolBinding": "JSONRPC", "protocolVersion": "1.0"},
			},
		})
	})
	log.Fatal(http.ListenAndServe(address, nil))
}
