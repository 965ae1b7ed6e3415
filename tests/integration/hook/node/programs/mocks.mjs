import axios from 'axios';
import { http, HttpResponse } from 'msw';
import { setupServer } from 'msw/node';
import undici from 'undici';
const server = setupServer(
  http.post('https://shop.test/pay', ({ request }) => HttpResponse.json([request.url, ...request.headers])),
);
server.listen({ onUnhandledRequest: 'bypass' });
print((await axios.post('https://shop.test/pay')).data, (await axios.post(SHOP, 'order')).data);
server.close();
const agent = new undici.MockAgent();
agent.disableNetConnect();
undici.setGlobalDispatcher(agent);
agent
  .get('https://shop.test')
  .intercept({ path: '/pay' })
  .reply(200, ({ origin, headers }) => [origin, headers]);
print(await (await fetch('https://shop.test/pay')).json());
