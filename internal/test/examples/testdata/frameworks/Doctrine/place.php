<?php
require $argv[1];

echo $entityManager->wrapInTransaction(fn() => recordPlaced($entityManager->getConnection(), 42)), "\n";
