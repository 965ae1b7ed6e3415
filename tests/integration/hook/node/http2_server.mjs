// Speaks only HTTP/2, without TLS, and prints its port.
import { createServer } from 'node:http2';

const server = createServer().on('stream', (stream, head) => {
  stream.on('error', () => {});
  const path = head[':path'];
  if (path === '/empty') return stream.respond({ ':status': 204 });
  if (path === '/reset') return stream.destroy(new Error('reset'));
  if (path === '/draining') stream.session.close();
  const names = Object.keys(head).filter((name) => !/content-length|idempotency-key/.test(name));
  stream.respond({ 'x-seen': names.sort().join(), 'set-cookie': ['a=1', 'b=2'] }, { waitForTrailers: path === '/grpc' });
  stream.once('wantTrailers', () => stream.sendTrailers({ 'grpc-status': '0' }));
  if (path === '/cut') return stream.write('half', () => setImmediate(() => stream.destroy(new Error('cut'))));
  return stream.pipe(stream);
});
server.listen(0, '127.0.0.1', () => console.log(server.address().port));
