from shop import charge

import quorate

with quorate.Client() as client:  # connects to ports 8101-8103 by default
    handle = client.submit(charge, order="o-1", cents=1250)
    print(handle.result(timeout=30))
