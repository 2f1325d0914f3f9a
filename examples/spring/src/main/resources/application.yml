# The database comes from SPRING_DATASOURCE_URL, SPRING_DATASOURCE_USERNAME and SPRING_DATASOURCE_PASSWORD.
inbox:
  nats-url: ${NATS_URL}
  name: email
  stream: EVENTS
  subjects: [events.order.placed]
