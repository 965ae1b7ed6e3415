import axios from 'axios';
import nock from 'nock';
nock('https://shop.test')
  .post('/pay')
  .twice()
  .reply(function () {
    return [200, this.req.headers];
  });
print((await axios.post('https://shop.test/pay', 'order')).data);
print(await (await fetch('https://shop.test/pay', { method: 'POST' })).json());
nock.restore();
nock.recorder.rec({ dont_print: true, output_objects: true, enable_reqheaders_recording: true });
print(
  (await axios.post(SHOP, 'order')).data,
  nock.recorder.play().map(({ scope, path, reqheaders }) => [scope, path, reqheaders]),
);
